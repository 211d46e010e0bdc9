"""Creates the table and protects it in one transaction."""

from django.db import migrations, models
from ringfence.guard import migrate


class Migration(migrations.Migration):
    operations = (
        migrations.CreateModel(
            "Note", [("id", models.AutoField(primary_key=True)), ("text", models.TextField())]
        ),
        migrations.CreateModel(
            "Tag",
            [
                ("id", models.AutoField(primary_key=True)),
                ("name", models.TextField(unique=True)),
                ("note", models.ForeignKey("notes.Note", models.CASCADE)),
            ],
        ),
        migrations.RunPython(lambda apps, editor: migrate(editor.connection)),
        migrations.RunSQL(
            "SELECT ringfence.protect('notes_note', 'note/{id}'), ringfence.exclude('notes_tag')"
        ),
    )
