from django.urls import path

from shop import views

urlpatterns = [
    path("seats/<seat>", views.reserve),
    path("orders/<order>", views.history),
    path("orders/<order>/payment", views.pay),
]
