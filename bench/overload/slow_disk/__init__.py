"""A folder for the import path of bookies, so that Python runs its `sitecustomize`."""
