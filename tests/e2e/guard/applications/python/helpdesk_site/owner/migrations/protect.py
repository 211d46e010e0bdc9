"""An empty migration, as from `makemigrations --empty`, to which the owner adds the protected tables."""

from django.db import migrations
from ringfence.guard import migrate  # +


class Migration(migrations.Migration):
    dependencies = (("helpdesk", "0043_fix_on_delete_behaviour"),)
    operations = (
        migrations.RunPython(lambda apps, editor: migrate(editor.connection)),  # +
        migrations.RunSQL("SELECT ringfence.protect('helpdesk_ticket', 'ticket/{id}')"),  # +
        migrations.RunSQL("SELECT ringfence.protect('helpdesk_followup', 'ticket/{ticket_id}')"),  # +
    )
