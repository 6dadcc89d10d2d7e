"""`metastore new`: command.py copies the files in project/, a small service with its tests."""
