from collections.abc import Callable

from django.conf import settings
from django.http import HttpRequest, JsonResponse
from django.views.decorators.http import require_GET, require_POST
from tickets import Unavailable

from raft import RaftError
from shop.cluster import tickets


def answer(call: Callable[[], object]) -> JsonResponse:
    try:
        return JsonResponse({"result": call()})
    except RaftError as error:
        awaits_migration = getattr(error, "reason", "") == "stored-types"
        other = 400 if error.outcome == "refused" and not awaits_migration else 503
        status = 409 if isinstance(error, Unavailable) else other
        return JsonResponse({"error": str(error)}, status=status)


@require_POST
def reserve(request: HttpRequest, seat: str) -> JsonResponse:
    email = request.POST.get("email", "")
    # A job has a size limit. Beyond it, the reservation could neither be paid nor expire.
    if not 0 < len(email) <= 254:
        return JsonResponse({"error": "email must have 1 to 254 characters"}, status=400)
    return answer(lambda: tickets.reserve(seat, email, settings.RESERVATION_SECONDS))


@require_POST
def pay(_: HttpRequest, order: str) -> JsonResponse:
    return answer(lambda: tickets.pay(order))


@require_GET
def history(_: HttpRequest, order: str) -> JsonResponse:
    return answer(lambda: tickets.history(order))
