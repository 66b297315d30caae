import os

ALLOWED_HOSTS = ["127.0.0.1", "localhost"]
INSTALLED_APPS = ["shop"]
ROOT_URLCONF = "shop.urls"

RAFT_ENDPOINTS = os.environ.get("RAFT_ENDPOINTS", "127.0.0.1:8001")
RESERVATION_SECONDS = float(os.environ.get("RESERVATION_SECONDS", "600"))
