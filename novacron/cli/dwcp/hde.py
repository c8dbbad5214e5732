"""``novacron hde``: show codecs and train a message compression dictionary."""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import TYPE_CHECKING, Any

from novacron.cli.dwcp import block_index
from novacron.cli.manual import manual
from novacron.cli.output.progress import format_size
from novacron.cli.output.tables import as_json, cell, pairs, table
from novacron.cli.stored import Subparsers, add_action
from novacron.system import rights

if TYPE_CHECKING:
    from novacron.dwcp.hde.training import Trained

EXIT_FAILED = 1


def register(subparsers: Subparsers) -> None:
    """Add the ``novacron hde`` compression command and its actions to the parser."""
    parser = subparsers.add_parser(
        "hde",
        help="Inspect compression and deduplication (HDE)",
        description="Show this host's codecs, train a compression dictionary for transfer control messages, and\nmanage the deduplication index.",
        epilog=manual(
            examples=[
                ("novacron hde show", "show codecs, dictionaries and settings"),
                (
                    "novacron hde train --from-traffic --output messages.zdict",
                    "train a dictionary on this node's traffic",
                ),
            ],
            files={"DATA_DIR/dwcp/messages/": "messages recorded with dwcp.hde.keep_messages"},
        ),
    )
    actions = parser.add_subparsers(dest="action", metavar="ACTION", required=True)

    show = add_action(
        actions,
        "show",
        "Show codecs, dictionaries and settings",
        "Show the data codecs and their library versions, the message dictionaries, and the dwcp.hde\nsettings. Inspects this host; does not contact the node.",
        [("novacron hde show --json", "")],
        {"0": "all are available", "1": "a codec or dictionary is missing; the reason is printed"},
    )
    show.set_defaults(run=show_codecs_and_dictionaries)

    train = add_action(
        actions,
        "train",
        "Train a message compression dictionary",
        "Train a dictionary on sample messages and report its gain on held-out samples. Copy the file\nto the nodes and set dwcp.hde.dictionary to it. Two nodes use it if both have it; otherwise\nthey use the built-in dictionary. It contains fragments of messages, including file names.",
        [
            (
                "novacron hde train --from-traffic --output messages.zdict",
                "from messages recorded with dwcp.hde.keep_messages",
            ),
            (
                "novacron hde train --samples one/ --size 16384 --output messages.zdict",
                "a larger dictionary, from one file per message",
            ),
        ],
        {"0": "the dictionary was written", "1": "too few messages, or they are unreadable"},
    )
    source = train.add_mutually_exclusive_group(required=True)
    source.add_argument(
        "--samples", metavar="DIR", type=Path, help="training messages, one per file"
    )
    source.add_argument(
        "--from-traffic", action="store_true", help="train on the node's recorded messages"
    )
    train.add_argument(
        "--output", metavar="FILE", type=Path, required=True, help="dictionary file to write"
    )
    train.add_argument(
        "--size",
        metavar="BYTES",
        type=int,
        help="maximum dictionary size, 1024 to 262144 (default: 8192)",
    )
    train.set_defaults(run=train_compression_dictionary)
    block_index.add_dedup_index_commands(actions)


def show_codecs_and_dictionaries(args: argparse.Namespace) -> int:
    from novacron.config.options import load_for_command
    from novacron.dwcp.hde.overview import overview

    found = overview(load_for_command(args).settings.dwcp.hde)
    codecs, messages = found["codecs"], found["messages"]
    all_usable = all(not one["why"] for one in codecs) and not messages["faults"]
    if args.json:
        print(as_json(found))
        return 0 if all_usable else EXIT_FAILED
    rows = [
        [one["codec"], "no" if one["why"] else "yes", one["version"] or None, one["why"] or None]
        for one in codecs
    ]
    print(table(("data codec", "usable", "library", "reason"), rows, wrap_last=True))
    print()
    columns = ("id", "origin", "bytes", "sha256", "file")
    dictionaries = [
        [one["id"], one["origin"], one["bytes"], one["sha256"][:16], one["file"]]
        for one in messages["dictionaries"]
    ]
    print(f"compression of control messages: zstd {messages['library'] or 'missing'}")
    if dictionaries:
        print(table(columns, dictionaries, optional=("sha256",)))
    for fault in messages["faults"]:
        print(f"not used: {cell(fault)}")
    print()
    print(pairs(found["settings"]))
    return 0 if all_usable else EXIT_FAILED


def train_compression_dictionary(args: argparse.Namespace) -> int:
    from novacron.durable import write_durably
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
    print(
        as_json(_trained_dictionary_json(trained, args.output))
        if args.json
        else _format_dictionary_gain(trained, args.output)
    )
    return 0


def _recorded_messages_dir(args: argparse.Namespace) -> Path:
    """Return the directory of recorded messages. Raises TrainingError if there is none."""
    from novacron.cli.stored import StoredNode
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


def _format_dictionary_gain(trained: Trained, path: Path) -> str:
    """Report how much a newly trained compression dictionary saves over the built-in one."""
    dictionary, gain = trained.dictionary, trained.gain
    saved = 1 - gain.trained / gain.shipped if gain.shipped else 0.0
    verdict = (
        f"{saved:.1%} smaller than with the built-in dictionary"
        if saved > 0
        else "no smaller than with the built-in dictionary; not worth using"
    )
    lines = [
        f"{path}: dictionary {dictionary.id} of {len(dictionary.content)} bytes, from {trained.samples} messages",
        f"{gain.messages} held-out messages: {verdict}",
        table(
            ("", "bytes", "relative"),
            [
                ["uncompressed", format_size(gain.plain), "100%"],
                ["built-in", format_size(gain.shipped), _format_percent(gain.shipped, gain.plain)],
                ["trained", format_size(gain.trained), _format_percent(gain.trained, gain.plain)],
            ],
        ),
    ]
    return "\n".join(lines)


def _format_percent(part: int, whole: int) -> str:
    return f"{part / whole:.1%}" if whole else "-"


def _trained_dictionary_json(trained: Trained, path: Path) -> dict[str, Any]:
    """Return the JSON summary of a newly trained compression dictionary."""
    dictionary = trained.dictionary
    return {
        "file": str(path),
        "id": dictionary.id,
        "bytes": len(dictionary.content),
        "sha256": dictionary.digest.hex(),
        "samples": trained.samples,
        "held_out": trained.gain._asdict(),
    }
