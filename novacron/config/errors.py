"""Configuration errors, reported all at once, each with its location and remedy."""

from __future__ import annotations

from collections.abc import Iterable

from novacron.config.provenance import Source
from novacron.errors import ConfigError, InvalidError
from novacron.record import Record


class ConfigProblem(Record):
    key: str
    """The dotted key; empty if the error concerns the whole file."""
    source: Source
    message: str
    """What is wrong, a clause without a full stop."""
    accepted: str = ""
    nearest: str = ""
    """The known name that is closest to the unknown one."""
    excerpt: str = ""
    """The line of the file and a caret below the column."""

    def __str__(self) -> str:
        text = f"{self.source}: "
        # The source may already name the key, as in `--set api.port`.
        if self.key and not text.endswith(f" {self.key}: "):
            text += f"{self.key}: "
        text += self.message
        if self.nearest:
            text += f"; did you mean {self.nearest}?"
        if self.accepted:
            text += f"; accepted: {self.accepted}"
        if self.excerpt:
            text += "\n" + self.excerpt
        return text


class ConfigInvalidError(ConfigError, InvalidError):
    """The configuration is invalid; :attr:`problems` lists all errors."""

    code = "config.invalid"

    def __init__(self, problems: Iterable[ConfigProblem]) -> None:
        self.problems = tuple(problems)
        first = self.problems[0]
        alone = len(self.problems) == 1
        super().__init__(
            "the configuration is invalid",
            why=str(first)
            if alone
            else f"{len(self.problems)} problems\n{self._format_problems()}",
            remedy="correct the configuration and try again; `novacron config check` validates it without starting, `novacron config explain KEY` shows a key's accepted values",
            key=first.key if alone else "",
        )

    def _format_problems(self) -> str:
        """Format the problems as a numbered list, with excerpts indented below."""
        return "\n".join(
            f"  {number}. {problem}".replace("\n", "\n     ")
            for number, problem in enumerate(self.problems, 1)
        )

    def __str__(self) -> str:
        return f"{self.what}: {self.why}\n{self.remedy[0].upper()}{self.remedy[1:]}."


class ConfigUnreadableError(ConfigError, InvalidError):
    """A configuration file cannot be read at all."""

    code = "config.unreadable"


def closest_match(word: str, known: Iterable[str]) -> str:
    """Return the entry of *known* that is most similar to *word*, or ""."""
    import difflib

    found = difflib.get_close_matches(word, list(known), n=1, cutoff=0.6)
    return found[0] if found else ""
