"""Places for the bytes of files other than our nodes: S3, HDFS and a shared directory."""
