from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True
    operations = (
        migrations.CreateModel(
            name="Release",
            fields=[
                ("id", models.TextField(primary_key=True, serialize=False)),
                ("version", models.BigIntegerField()),
                ("artifact", models.TextField()),
            ],
            options={"db_table": "releases"},
        ),
    )
