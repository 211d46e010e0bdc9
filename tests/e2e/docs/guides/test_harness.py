"""The harness accepts correct programs and detects each kind of wrong one."""

import pytest

from . import runs
from .compilers import link_packages, type_errors
from .programs import programs

PAGE = """
```python
# names.py
SCOPE = "release/eu"
```

1. A list item:

   ```python
   # lease.py
   import ringfence
   from names import SCOPE

   with ringfence.Client().run("a") as run, run.lease(SCOPE) as lease:
       print("fence", lease.fence)
   ```

```text
fence …
```

```ts
// unguarded.ts
import { createServer } from "node:http";

const port: number = 8080;
createServer((_, response) => response.end("{}")).listen(port, "127.0.0.1");
```

# Another section

```text
not the output of a program
```

```python
# remote.py
print("https://api.example.com")
```
"""


def parse(directory, text):
    (directory / "page.md").write_text(text)
    return programs(directory / "page.md")


@pytest.fixture(scope="module")
def page_programs(project):
    return parse(project, PAGE)


@pytest.mark.matrix
@runs("names.py", "lease.py")
def test_output_is_compared(guide):
    with pytest.raises(AssertionError, match="printed"):
        guide.run("lease.py", output="fence\n")
    assert guide.unchecked == {"names.py", "lease.py"}
    guide.run("lease.py")


@pytest.mark.matrix
@runs("unguarded.ts")
@pytest.mark.xfail(strict=True, raises=pytest.fail.Exception, reason="the service is never checked")
def test_starting_a_service_is_not_enough(guide):
    guide.serve("unguarded.ts")


@pytest.mark.matrix
@runs("unguarded.ts")
def test_unguarded_service_is_detected(guide):
    guide.serve("unguarded.ts")
    with pytest.raises(AssertionError, match="200 OK"):
        guide.write("PUT", "/notes/a", "note/a", json={})
    assert guide.unchecked.pop() == "unguarded.ts"
    assert not guide.programs["unguarded.ts"].outputs


@pytest.mark.matrix
@runs("remote.py")
def test_program_with_a_foreign_url_is_not_started(guide):
    with pytest.raises(AssertionError, match="not a server of this test"):
        guide.start("remote.py")
    guide.replace("https://api.example.com", guide.url(3000))
    guide.run("remote.py", output=f"{guide.url(3000)}\n")


@pytest.mark.matrix
def test_type_errors_name_the_line_in_the_page(tmp_path):
    link_packages(tmp_path)
    wrong = PAGE.replace('"release/eu"', "7").replace("port: number", "port: string")
    errors = type_errors(list(parse(tmp_path, wrong).values()), tmp_path)
    assert "page.md:14: error" in errors
    assert "page.md(26,7): error" in errors


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("```python\nprint()\n```", "names its file"),
        ("~~~ts\n// a.py\n~~~", "names its file"),
        ("```typescript\n// a.ts\n```", "instead of typescript"),
        ("```\nprint()\n```", "no language"),
        ("```js\n// a.js\n```\n" * 2, "already named"),
    ],
)
def test_malformed_block_is_rejected(tmp_path, text, message):
    with pytest.raises(AssertionError, match=message):
        parse(tmp_path, text)
