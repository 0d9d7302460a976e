from django.db import connection, migrations, models

import leasehold_locks as lh


class Migration(migrations.Migration):
    operations = (
        migrations.CreateModel(
            "Stock", [("id", models.AutoField(primary_key=True)), ("quantity", models.IntegerField())]
        ),
        migrations.RunSQL(lh.fence.schema(connection.vendor)),
    )
