"""The tasks of the queue."""

# mypy: disable-error-code=import-not-found

import hashlib

from wagtail.documents.models import Document

from editor.models import Checksum


def store_checksum(upload: str) -> None:
    with Document.objects.get(title=upload).open_file() as file:
        Checksum.objects.create(upload=upload, sha256=hashlib.sha256(file.read()).hexdigest())
