from ..collisions.github_site import github_certificate as github_certificate
from ..collisions.github_site import github_site as github_site
from ..presets.conftest import launch as launch
