"""Writes, replaces and reads a partitioned table through S3A, and writes its sums to found.json.

Its arguments are the endpoint, the access key, its secret, the bucket and the committer.
"""

import json
import sys
from pathlib import Path

from pyspark.sql import SparkSession

CLOUD = "org.apache.spark.internal.io.cloud"
SETTINGS = {
    "spark.master": "local[2]",
    "spark.ui.enabled": "false",
    "spark.driver.host": "127.0.0.1",
    "spark.driver.bindAddress": "127.0.0.1",
    "spark.driver.extraClassPath": "/usr/local/lib/spark-s3a/*",
    "spark.driver.extraJavaOptions": "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC",
    "spark.local.dir": "scratch",
    "spark.sql.shuffle.partitions": "2",
}
WITH_S3A_COMMITTER = {
    "spark.sql.sources.commitProtocolClass": f"{CLOUD}.PathOutputCommitProtocol",
    "spark.sql.parquet.output.committer.class": f"{CLOUD}.BindingParquetOutputCommitter",
}

if __name__ == "__main__":
    endpoint, key, secret, bucket, committer = sys.argv[1:]
    s3a = {
        "endpoint": endpoint,
        "endpoint.region": "us-east-1",
        "path.style.access": "true",
        "access.key": key,
        "secret.key": secret,
        # The default would also ask a cloud's instance metadata.
        "aws.credentials.provider": "org.apache.hadoop.fs.s3a.SimpleAWSCredentialsProvider",
        "buffer.dir": "buffers",
        "multipart.size": "5M",
        "multipart.threshold": "5M",
        "committer.name": committer,
    }
    settings = SETTINGS | {f"spark.hadoop.fs.s3a.{name}": value for name, value in s3a.items()}
    settings |= {} if committer == "file" else WITH_S3A_COMMITTER
    spark = SparkSession.builder.config(map=settings).getOrCreate()
    table, large = f"s3a://{bucket}/table", f"s3a://{bucket}/large"
    for mode, first, end in (("error", 0, 50), ("overwrite", 0, 900), ("append", 900, 1000)):
        rows = spark.range(first, end).selectExpr("id", "id % 3 AS day")
        rows.write.mode(mode).partitionBy("day").parquet(table)
    spark.range(100_000).selectExpr("sha2(string(id), 512)").coalesce(1).write.csv(large)
    sums = spark.read.parquet(table).groupBy("day").sum("id").orderBy("day").collect()
    found = {"sums": [each[1] for each in sums], "lines": spark.read.csv(large).count()}
    Path("found.json").write_text(json.dumps(found))
    spark.stop()
