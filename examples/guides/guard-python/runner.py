"""Runs Django's tests with a local cluster. Set `TEST_RUNNER = "runner.Runner"`."""

import os
from tempfile import TemporaryDirectory
from typing import Any

from django.test.runner import DiscoverRunner
from ringfence.testing import local_cluster


class Runner(DiscoverRunner):
    def run_tests(self, *args: Any, **options: Any) -> int:
        with TemporaryDirectory() as directory, local_cluster(directory):
            os.environ.update(RINGFENCE_DIR=directory, RINGFENCE_URL="", RINGFENCE_TOKEN="")
            return super().run_tests(*args, **options)
