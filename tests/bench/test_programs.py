"""Which Go builds the provider."""

import pytest

from bench import programs


@pytest.mark.parametrize(
    ("version", "builds", "lints"),
    [("1.19.8", False, False), ("1.26.8", True, True), ("1.100rc1", True, False)],
)
def test_a_later_go_builds_and_an_earlier_one_is_named(
    tmp_path, monkeypatch, version, builds, lints
):
    (go := tmp_path / "go").write_text(f"#!/bin/sh\necho go version go{version} linux/amd64\n")
    go.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(programs, "LAB", tmp_path / "lab")
    for find, is_enough in ((programs.go, builds), (programs.go_for_staticcheck, lints)):
        if is_enough:
            assert find() == go
        else:
            with pytest.raises(programs.MissingProgramError, match=r"Go 1\.26.*/go is Go 1\.\d+\."):
                find()
