# Disks for files, a volume for sorts, and backups to a volume, with certificates and accounts.
tls:
  enabled: true
fileDisks:
  - {name: one, size: 1Ti, storageClass: large}
  - {name: two, size: 1Ti}
settings:
  sort_roots: [/mnt/sorts]
extraVolumes:
  - {name: sorts, emptyDir: {}}
extraVolumeMounts:
  - {name: sorts, mountPath: /mnt/sorts}
backup:
  enabled: true
  keep: 2
  volume:
    persistentVolumeClaim: {claimName: backups}
  keySecret: backup-key
  loginSecret: backup-login
