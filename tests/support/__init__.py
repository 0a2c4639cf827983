"""The code that scenarios share: one `cluster.Cluster`, one `waiting.wait_until`, and a module for each other job."""
