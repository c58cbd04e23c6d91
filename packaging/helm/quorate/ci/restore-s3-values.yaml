# A new release that is restored from S3, and saves its backups there later.
backup:
  enabled: true
  url: s3://backups/quorate
  urlSecret: backup-s3
  keySecret: backup-key
  loginSecret: backup-login
  scratch:
    emptyDir: {sizeLimit: 20Gi}
restore:
  enabled: true
