"""The API, in front of Wagtail's pages. It has no login, since only a test reaches it."""

# mypy: disable-error-code=import-not-found

import django_rq
from django.core.files.base import ContentFile
from django.db import transaction
from django.http import HttpRequest, HttpResponse
from django.urls import include, path
from django.views.decorators.csrf import csrf_exempt
from home.models import HomePage
from wagtail.documents.models import Document

from editor.tasks import store_checksum


def report_health(request: HttpRequest) -> HttpResponse:
    return HttpResponse(f"{HomePage.objects.count()} pages")


def publish_page(request: HttpRequest, slug: str) -> HttpResponse:
    with transaction.atomic():
        home = HomePage.objects.select_for_update().get(depth=2)
        page = home.add_child(instance=HomePage(title=request.body.decode(), slug=slug))
        page.save_revision().publish()
    return HttpResponse(f"/{slug}/")


def store_upload(request: HttpRequest, name: str) -> HttpResponse:
    document = Document.objects.create(title=name, file=ContentFile(request.read(), name))
    return HttpResponse(document.url)


def queue_checksum(request: HttpRequest, name: str) -> HttpResponse:
    return HttpResponse(django_rq.enqueue(store_checksum, name).id)


urlpatterns = [
    path("health", report_health),
    path("api/pages/<slug:slug>", csrf_exempt(publish_page)),
    path("api/uploads/<name>", csrf_exempt(store_upload)),
    path("api/checksums/<name>", csrf_exempt(queue_checksum)),
    path("", include("mysite.urls")),
]
