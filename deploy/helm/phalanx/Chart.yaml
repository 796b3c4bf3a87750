apiVersion: v2
name: phalanx
description: An API gateway that is a cluster by itself, without a database.
type: application
version: 0.4.0
appVersion: "0.4.0"
kubeVersion: ">=1.27.0-0"
