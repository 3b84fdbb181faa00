"""The other clusters: `directory` knows them, and `links` connects to them."""
