"""The messages of etcd v3. The *.proto files define them, and etcd.binpb is the output of protoc.

messages.py creates the message classes at run time, in a separate descriptor pool. Generated
modules would register the same names in the default pool as an etcd client in the same process.
The *_pb2.pyi stubs, which protoc also generates, describe these classes to type checkers.

If you change a *.proto file, run `python3 scripts/support/compile_protocol.py`. A test checks that
etcd.binpb and the stubs match the *.proto files.
"""
