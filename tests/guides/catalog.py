"""All stories. Each has its own test file, so that they run side by side."""

from importlib import import_module
from pathlib import Path

from tests.guides.stories import Story

STORIES: list[Story] = [
    import_module(f"tests.guides.{file.stem}").STORY
    for file in sorted(Path(__file__).parent.glob("test_story_*.py"))
]
