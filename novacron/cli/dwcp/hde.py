"""``novacron hde``: show codecs and train a message compression dictionary."""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

from novacron.cli.command import DATA_DIRECTORY, Command, Group
from novacron.cli.dwcp import block_index
from novacron.cli.options import flag, one_of, option
from novacron.cli.output.progress import format_size
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import cell, pairs, table
from novacron.cli.stored import StoredNode
from novacron.config.options import load_for_command
from novacron.durable import write_durably
from novacron.system import rights

if TYPE_CHECKING:
    from novacron.dwcp.hde.training import Trained

EXIT_FAILED = 1


def show_codecs_and_dictionaries(args: argparse.Namespace) -> int:
    from novacron.dwcp.hde.overview import overview

    found = overview(load_for_command(args).settings.dwcp.hde)
    print_result(args, found, _format_overview(found))
    is_broken = any(one["why"] for one in found["codecs"]) or found["messages"]["faults"]
    return EXIT_FAILED if is_broken else 0


def _format_overview(found: dict[str, Any]) -> Iterator[str]:
    codecs, messages = found["codecs"], found["messages"]
    rows = [[one["codec"], not one["why"], one["version"], one["why"]] for one in codecs]
    yield table(("data codec", "usable", "library", "reason"), rows, wrap_last=True)
    yield f"\ncompression of control messages: zstd {messages['library'] or 'missing'}"
    dictionaries = [
        [one["id"], one["origin"], one["bytes"], one["sha256"][:16], one["file"]]
        for one in messages["dictionaries"]
    ]
    if dictionaries:
        yield table(("id", "origin", "bytes", "sha256", "file"), dictionaries, optional=("sha256",))
    yield from (f"not used: {cell(fault)}" for fault in messages["faults"])
    yield f"\n{pairs(found['settings'])}"


def train_compression_dictionary(args: argparse.Namespace) -> int:
    from novacron.dwcp.hde.dictionary import serialize_dictionary
    from novacron.dwcp.hde.training import DEFAULT_BYTES, read_samples, train

    directory = args.samples if args.samples is not None else _recorded_messages_dir(args)
    with rights.as_reader(directory):
        samples = read_samples(directory)
    trained = train(samples, DEFAULT_BYTES if args.size is None else args.size)
    dictionary = trained.dictionary
    try:
        with rights.as_writer(args.output):
            write_durably(args.output, serialize_dictionary(dictionary.id, dictionary.content))
    except OSError as exc:
        from novacron.dwcp.hde.errors import TrainingError

        raise TrainingError(
            f"cannot write {args.output}",
            why=exc.strerror or str(exc),
            remedy="choose a file in an existing, writable directory",
        ) from exc
    document = {
        "file": str(args.output),
        "id": dictionary.id,
        "bytes": len(dictionary.content),
        "sha256": dictionary.digest.hex(),
        "samples": trained.samples,
        "held_out": trained.gain._asdict(),
    }
    return print_result(args, document, _format_dictionary_gain(trained, args.output))


def _recorded_messages_dir(args: argparse.Namespace) -> Path:
    """Return the directory of recorded messages. Raises TrainingError if there is none."""
    from novacron.dwcp.hde.errors import TrainingError

    directory: Path = StoredNode(args, change=False).directory.root / "dwcp" / "messages"
    if not directory.is_dir():
        raise TrainingError(
            "no messages to train on",
            why=f"the node has recorded none in {directory}",
            remedy="set dwcp.hde.keep_messages, restart the node, run some transfers and retry",
            key="dwcp.hde.keep_messages",
        )
    return directory


def _format_dictionary_gain(trained: Trained, path: Path) -> Iterator[str]:
    """Report how much a newly trained compression dictionary saves over the built-in one."""
    dictionary, gain = trained.dictionary, trained.gain
    saved = 1 - gain.trained / gain.shipped if gain.shipped else 0.0
    verdict = (
        f"{saved:.1%} smaller than with the built-in dictionary"
        if saved > 0
        else "no smaller than with the built-in dictionary; not worth using"
    )
    yield f"{path}: dictionary {dictionary.id} of {len(dictionary.content)} bytes, from {trained.samples} messages"
    yield f"{gain.messages} held-out messages: {verdict}"
    rows = [
        ["uncompressed", format_size(gain.plain), "100%"],
        ["built-in", format_size(gain.shipped), _format_percent(gain.shipped, gain.plain)],
        ["trained", format_size(gain.trained), _format_percent(gain.trained, gain.plain)],
    ]
    yield table(("", "bytes", "relative"), rows)


def _format_percent(part: int, whole: int) -> str:
    return f"{part / whole:.1%}" if whole else "-"


COMMANDS = [
    Group(
        "hde - Inspect compression and deduplication (HDE)",
        "Show this host's codecs, train a compression dictionary for transfer control messages, and\nmanage the deduplication index.",
        {
            "novacron hde show": "show codecs, dictionaries and settings",
            "novacron hde train --from-traffic --output messages.zdict": "train a dictionary on this node's traffic",
        },
        Command(
            "show - Show codecs, dictionaries and settings",
            "Show the data codecs and their library versions, the message dictionaries, and the dwcp.hde\nsettings. Inspects this host; does not contact the node.",
            {"novacron hde show --json": ""},
            show_codecs_and_dictionaries,
            exit_codes={
                "0": "all are available",
                "1": "a codec or dictionary is missing; the reason is printed",
            },
        ),
        Command(
            "train - Train a message compression dictionary",
            "Train a dictionary on sample messages and report its gain on held-out samples. Copy the file\nto the nodes and set dwcp.hde.dictionary to it. Two nodes use it if both have it; otherwise\nthey use the built-in dictionary. It contains fragments of messages, including file names.",
            {
                "novacron hde train --from-traffic --output messages.zdict": "from messages recorded with dwcp.hde.keep_messages",
                "novacron hde train --samples one/ --size 16384 --output messages.zdict": "a larger dictionary, from one file per message",
            },
            train_compression_dictionary,
            one_of(
                option("--samples DIR", "training messages, one per file", type=Path),
                flag("--from-traffic", "train on the node's recorded messages"),
                required=True,
            ),
            option("--output FILE", "dictionary file to write", type=Path, required=True),
            option(
                "--size BYTES", "maximum dictionary size, 1024 to 262144 (default: 8192)", type=int
            ),
            exit_codes={
                "0": "the dictionary was written",
                "1": "too few messages, or they are unreadable",
            },
        ),
        *block_index.COMMANDS,
        reach=DATA_DIRECTORY,
        files={"DATA_DIR/dwcp/messages/": "messages recorded with dwcp.hde.keep_messages"},
    )
]
