"""The table that the queue's worker writes."""

# mypy: disable-error-code=import-not-found

from django.db import models


class Checksum(models.Model):  # type: ignore[misc]
    """The SHA-256 of an upload, as the queue's worker has read it from the volume."""

    id = models.AutoField(primary_key=True)
    upload = models.TextField()
    sha256 = models.TextField()
