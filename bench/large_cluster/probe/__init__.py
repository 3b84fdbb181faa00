"""On the path of the servers, so that Python imports `sitecustomize`."""
