apiVersion: v2
name: txraft
description: A txraft cluster with TLS, scheduled backups and workers
version: 0.13.0
appVersion: 0.13.0
