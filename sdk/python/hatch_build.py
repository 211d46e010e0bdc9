"""Adds the guard's migrations, which the repository keeps in the Rust crate, to the Python packages."""

from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class MigrationsHook(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        # An editable installation reads them from the repository, and a source archive already has them.
        if version == "editable" or Path(self.root, "PKG-INFO").exists():
            return

        migrations = Path(self.root, "../../crates/guard/sql").resolve()
        if not migrations.is_dir():
            raise FileNotFoundError(
                f"the directory {migrations} is missing; install from a whole checkout or a source archive"
            )
        prefix = "src/" if self.target_name == "sdist" else ""
        build_data["force_include"][str(migrations)] = f"{prefix}ringfence/guard/sql"
