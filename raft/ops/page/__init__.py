"""The files of the web page; they are served as they are."""
