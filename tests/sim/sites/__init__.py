"""Two or three whole clusters in one run, which replicate a topic. Start reading at `world`."""
