"""Creates the table of checksums."""

# mypy: disable-error-code=import-not-found

from django.db import migrations, models


class Migration(migrations.Migration):  # type: ignore[misc]
    operations = (
        migrations.CreateModel(
            "Checksum",
            [("id", models.AutoField(primary_key=True)), ("upload", models.TextField()), ("sha256", models.TextField())],
        ),
    )
