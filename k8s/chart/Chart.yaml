apiVersion: v2
name: muster
description: An XMPP server in which many nodes act as one domain
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.30.0-0"
keywords: [xmpp, chat]
