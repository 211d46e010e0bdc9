"""Lists the public items of an SDK that have no summary."""

import argparse
import sys

from . import python, typescript
from .model import undocumented

READERS = {"python": python.read, "typescript": typescript.read}

parser = argparse.ArgumentParser(prog="python -m reference.sdk", description=__doc__)
parser.add_argument("sdk", choices=READERS)
sys.exit("\n".join(undocumented(READERS[parser.parse_args().sdk]())) or 0)
