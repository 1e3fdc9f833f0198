apiVersion: v2
name: dunlin
description: A Dunlin cluster, a leaderless database for Cassandra's applications
type: application
version: 0.3.0
appVersion: 0.3.0
