"""Noting a module does not run a query of Django that it holds."""

import subprocess
import sys
from importlib.util import find_spec

import pytest

PROGRAM = """
import django
from django.conf import settings
from parallelz.system.imports.checksums import Checksum

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(DATABASES={"default": database})
django.setup()
from django.db import connection, models

class Sample(models.Model):
    class Meta:
        app_label = "lab"

with connection.schema_editor() as editor:
    editor.create_model(Sample)
query = Sample.objects.all()
before = Checksum(query).value
Sample.objects.create()
print(len(query), Checksum(query).value != before)
"""


@pytest.mark.slow
@pytest.mark.skipif(find_spec("django") is None, reason="Django is not installed")
def test_a_query_of_django_runs_only_when_the_program_reads_it():
    # In a process of its own, because Django's configuration cannot be undone.
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True)
    assert output.split() == ["1", "True"]
