from ..presets.conftest import launch as launch
