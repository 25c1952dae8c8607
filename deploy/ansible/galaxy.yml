---
namespace: baton
name: failover
version: 0.6.0
description: Install, configure and upgrade Baton's coordinators and agents
readme: README.md
authors: [Baton's maintainers]
license: [Apache-2.0]
tags: [database, infrastructure, linux]
