"""Names, certificates and keys: values and files, without sockets and without Twisted."""
