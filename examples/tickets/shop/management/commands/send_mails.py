import logging
import time

from django.core.mail import EmailMessage
from django.core.management.base import BaseCommand
from mailer import mail_one
from shop.cluster import coordination, tickets


def send(email: str, text: str, idempotency_key: str) -> None:
    headers = {"Message-ID": f"<{idempotency_key}@shop.example>"}
    EmailMessage("Your order", text, to=[email], headers=headers).send()


class Command(BaseCommand):
    help = "Send the mails of paid and expired orders. Run as many workers as you like."

    def handle(self, *_: object, **__: object) -> None:
        with coordination:
            while True:
                try:
                    mail_one(tickets, coordination, send)
                except Exception:
                    logging.getLogger(__name__).exception("A mail job failed; trying again")
                    time.sleep(10)
