"""The messages of etcd v3. The *.proto files define them, and etcd.binpb is the output of protoc.

messages.py creates the message classes at run time, in a separate descriptor pool. Generated
modules would register the same names in the default pool as an etcd client in the same process.

If you change a *.proto file, run `python3 scripts/support/compile_protocol.py`. A test checks that
etcd.binpb matches the *.proto files.
"""
