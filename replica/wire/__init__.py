"""Generated protobuf and gRPC code. `make protos` generates it from `protos/`; it is committed and never edited.

`v1` holds the generated modules of `synod/v1`, `etcd` those of `etcd/v3`, which only the gateway for etcd's clients
imports. They import grpc and protobuf and nothing of the project.
`protos.sha256` lists the files that were generated and what they were generated from; `make check` compares.
"""
