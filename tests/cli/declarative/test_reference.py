"""The reference of the keys of an apply file."""

import runpy

from novacron.cli.declarative import keys


def test_the_reference_is_current_and_explains_every_key(repository):
    page = (repository / "docs/reference/apply-file.md").read_text()
    generator = runpy.run_path(str(repository / "tools/generate/apply_file.py"))
    assert page == generator["rendered"](), "run make docs"
    tables = [one for name, one in vars(keys).items() if name.isupper() and isinstance(one, dict)]
    every_key = [key for table in tables for key in table.values() if isinstance(key, keys.Key)]
    assert len(every_key) > 60
    assert [key.name for key in every_key if not key.about or f"| `{key.name}` |" not in page] == []
