"""The commands that run, secure and check servers. They import server code only once they run."""
