"""A Django project that sells seats. With the nodes of `raft init --machine tickets:Tickets`, run:

gunicorn --preload -w 4 shop.wsgi
raft worker mailer:worker
"""

import os
import sys

from django.core.management import execute_from_command_line

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")
execute_from_command_line(sys.argv)
