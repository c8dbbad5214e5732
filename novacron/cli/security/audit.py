"""``novacron audit``: verify, read and export the audit log."""

from __future__ import annotations

import argparse
import json
import sys
import time
from collections import deque
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

from novacron import __version__
from novacron.cli.cluster_wide import read_cluster, warn, warn_missing_nodes
from novacron.cli.command import DATA_DIRECTORY, Command, Group
from novacron.cli.follower import RetryingClient
from novacron.cli.options import CONNECTION, flag, option, together
from novacron.cli.output.manual_pages import see_lines
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import table
from novacron.cli.security import audit_anchors
from novacron.cli.stored import ArgumentError, StoredNode, new_file, parse_duration
from novacron.parsing.text import format_count
from novacron.security.audit.export import FORMATS, Selection, header, render
from novacron.security.audit.files import audit_files
from novacron.security.audit.pages import encode_search_terms
from novacron.security.audit.record import COLUMNS
from novacron.security.storage import disk_errors
from novacron.system import rights

if TYPE_CHECKING:
    from novacron import responses
    from novacron.security.audit.verification import AuditVerification

MAX_PAGE_RECORDS = 500


def verify_audit_log(args: argparse.Namespace) -> int:
    from novacron.security.audit.head import AuditHead
    from novacron.security.audit.verification import verify

    node: StoredNode | None = None
    if args.path:
        directory, head = Path(args.path), None
        with rights.as_reader(directory):
            is_log = directory.is_file() or bool(audit_files(directory))
        if not is_log:
            raise ArgumentError(
                f"cannot verify {directory}",
                why="the path is neither a file nor a directory with audit-*.jsonl files",
                remedy="give an exported file, or the directory that contains the log files",
            )
    else:
        node = StoredNode(args, change=False)
        directory = node.directory.audit
        head = AuditHead(node.directory.secrets / "audit.head")
    # Read the anchors first, so that every anchored record is already in the log.
    anchors = audit_anchors.load_anchors(args, node)
    with rights.as_reader(directory):
        result = verify(directory, head, after=args.after, filtered=args.filtered, anchors=anchors)
    print_result(args, result.document(), _format_verification(result))
    return 0 if result.ok else 1


def _format_verification(result: AuditVerification) -> Iterator[str]:
    yield from map(str, result.problems)
    verdict = "No tampering found." if result.ok else audit_anchors.failure_summary(result)
    span = f" ({result.first_seq} to {result.last_seq})" if result.records else ""
    yield f"{format_count(result.records, 'record')}{span} in {format_count(result.files, 'file')}. {verdict}"
    yield from see_lines(verdict, start="see: ")
    if result.pruned_through:
        yield f"Records 1 to {result.pruned_through} were pruned by age, as recorded in the log; verified from record {result.first_seq}."
    yield from audit_anchors.anchor_summary(result)
    if result.last_hash:
        yield f"Hash of record {result.last_seq}: {result.last_hash}"


def show_audit_log(args: argparse.Namespace) -> int:
    columns: tuple[str, ...] = ("seq", "time", "action", "actor", "target", "outcome", "source")
    if args.cluster:
        response, columns = _fetch_cluster_audit_records(args), ("node", *columns)
    else:
        response = {"records": _read_latest_audit_records(args)}
    shown = [
        {**record, "actor": _actor_and_user(record), "target": _target_and_name(record)}
        for record in response["records"]
    ]
    rows = [[record.get(column) for column in columns] for record in shown]
    return print_result(args, response, table(columns, rows, optional=("source",)))


def _read_latest_audit_records(args: argparse.Namespace) -> list[dict[str, Any]]:
    if args.at_node or args.address:
        raise ArgumentError(
            "cannot show the audit log of another node",
            why="without --cluster, this command reads the files of this host",
            remedy="add --cluster",
        )
    node = StoredNode(args, change=False)
    selection, words = _build_audit_filter(args), encode_search_terms(args.search.split())
    newest: deque[dict[str, Any]] = deque(maxlen=max(1, args.last))
    for line in _read_audit_log_lines(node.directory.audit):
        record = _parse_record(line) if all(word in line.lower() for word in words) else None
        if record is not None and selection.matches(record):
            newest.append(record)
    return list(newest)


def _fetch_cluster_audit_records(args: argparse.Namespace) -> dict[str, Any]:
    follower, count = RetryingClient(args, warn), max(1, args.last)
    query = {**_build_audit_filter(args)._asdict(), "search": args.search}
    del query["after"]
    records: list[dict[str, Any]] = []
    missing: dict[str, responses.MissingNode] = {}
    damaged: set[str] = set()

    def fetch_next_audit_page() -> Any:
        limit = min(MAX_PAGE_RECORDS, count - len(records))
        return read_cluster(follower.client, "audit", {**query, "limit": limit})

    page: responses.ClusterAudit = fetch_next_audit_page()
    while True:
        records += page["records"]
        missing |= {node["node_id"]: node for node in page["missing_nodes"]}
        damaged.update(page["damaged"])
        if not page["more"] or len(records) >= count:
            break
        query["cursor"] = page["cursor"]
        page = follower.retry(fetch_next_audit_page)
    response = {"records": records[::-1], "missing_nodes": list(missing.values())}
    warn_missing_nodes(response, "audit records")
    for name in sorted(damaged):
        warn(f"skipped corrupt records of {name}; run `novacron audit verify` on that node")
    return response


def _target_and_name(record: dict[str, Any]) -> str:
    """Format a record's target with the full name, unless that is how it was typed."""
    target, details = str(record.get("target", "")), record.get("details")
    if not isinstance(details, dict) or not (name := details.get("name")):
        return target
    if (new_name := details.get("new_name", name)) != name:
        return f"{target} ({name} to {new_name})"
    return (
        target if name in target.split("/") or not target.startswith("/") else f"{target} ({name})"
    )


def _actor_and_user(record: dict[str, Any]) -> str:
    """Format a record's actor with the user's name, since a host's users share one token."""
    details = record.get("details")
    user = details.get("user") if isinstance(details, dict) else None
    return f"{record['actor']} for {user}" if user else str(record["actor"])


def export_audit_log(args: argparse.Namespace) -> int:
    node = StoredNode(args, change=False)
    if args.output:
        with new_file(args.output) as file:
            count, damaged = _write_records(node.directory.audit, args, file.write)
        document = {"records": count, "damaged": damaged, "file": args.output}
        print_result(args, document, f"Exported {format_count(count, 'record')} to {args.output}.")
    else:
        count, damaged = _write_records(node.directory.audit, args, sys.stdout.buffer.write)
        sys.stdout.buffer.flush()
    if damaged:
        print(f"Skipped {damaged} corrupt lines; see `novacron audit verify`.", file=sys.stderr)
    return 1 if damaged else 0


def _write_records(
    directory: Path, args: argparse.Namespace, write: Callable[[bytes], object]
) -> tuple[int, int]:
    """Write the selected records; return the counts of written and skipped corrupt lines."""
    selection, version = _build_audit_filter(args), __version__
    # A full export keeps corrupt lines, so that verifying it finds them.
    faithful = args.format == "jsonl" and selection.is_unfiltered
    count = damaged = 0
    write(header(args.format).encode())
    for line in _read_audit_log_lines(directory):
        record = _parse_record(line)
        if record is None:
            if faithful:
                write(line + b"\n")
                count += 1
            else:
                damaged += 1
        elif selection.matches(record):
            write(render(record, line, args.format, version).encode("utf-8", "backslashreplace"))
            count += 1
    return count, damaged


def _parse_record(line: bytes) -> dict[str, Any] | None:
    """Parse an audit record without verifying it; return None if *line* is malformed."""
    try:
        record = json.loads(line)
    except (ValueError, RecursionError):
        return None
    if not isinstance(record, dict) or not record.keys() >= set(COLUMNS):
        return None
    return record if isinstance(record["seq"], int) else None


def _build_audit_filter(args: argparse.Namespace) -> Selection:
    return Selection(
        after=getattr(args, "after", 0),
        since=args.since,
        until=args.until,
        actor=args.actor or "",
        action=args.only or "",
        outcome=args.outcome or "",
    )


def parse_time(text: str) -> float:
    """Parse a date, a time or a duration before now into seconds since the epoch."""
    if text[-1:] in "smhd" and text[:-1].replace(".", "", 1).isdecimal():
        return time.time() - parse_duration(text)
    try:
        found = datetime.fromisoformat(text)
    except ValueError:
        raise argparse.ArgumentTypeError(
            "expected 2026-01-31, 2026-01-31T12:00:00Z or 24h; the default time zone is UTC"
        ) from None
    return (found if found.tzinfo else found.replace(tzinfo=UTC)).timestamp()


def _read_audit_log_lines(directory: Path) -> Iterator[bytes]:
    for path in audit_files(directory):
        with disk_errors("read", path), path.open("rb") as file:
            yield from (line[:-1] for line in file if line.endswith(b"\n"))


_AFTER = option("--after SEQ", "only audit records after this sequence number", type=int, default=0)
_FILTERS = together(
    option("--action PREFIX", "audited action's prefix", dest="only"),
    option("--actor PREFIX", "filter audit records by actor prefix"),
    option("--outcome", "audited outcome", choices=("started", "success", "denied", "failure")),
    option(
        "--since TIME",
        "start time: 2026-01-31, 2026-01-31T12:00:00Z, or 24h for the last day",
        type=parse_time,
    ),
    option("--until TIME", "only records before TIME", type=parse_time),
)

COMMANDS = [
    Group(
        "audit - Verify, read and export the audit log",
        "Verify, read and export this node's audit log. Each record contains the hash of the previous\none, so modified, removed or truncated records are detected.",
        {
            "novacron audit verify": "check for tampering",
            "novacron audit verify --anchors": "also detect tampering by root on this host",
            "novacron audit show --last 50 --action token": "show recent token operations",
            "novacron audit export --output audit.jsonl": "",
        },
        Command(
            "verify - Check the audit log for tampering",
            "Check each record against the previous one, and the last against the head file. Safe while the\nnode is running. Prints the hash of the last record, to store elsewhere and compare later. If\nnodes share a PostgreSQL database, --anchors does that comparison, and detects a completely\nrewritten chain or a log truncated together with its head.",
            {
                "novacron audit verify": "this node's log",
                "novacron audit verify --anchors": "compare with the anchors in the shared database",
                "novacron audit verify --path /evidence/audit --anchors anchors.json": "verify a copy on a trusted host",
                "novacron audit verify --after 5120": "skip known corruption",
                "novacron audit verify --path audit.jsonl": "an exported file, which has no head",
            },
            verify_audit_log,
            _AFTER,
            option(
                "--path PATH",
                "verify an exported file (JSON lines or CSV), or the audit-*.jsonl files in a directory, without a head",
            ),
            flag("--filtered", "with --path: allow gaps, because the export was filtered"),
            option(
                "--anchors FILE",
                "also compare the log with its anchors: from FILE, as printed by `novacron audit anchors --json`, or without FILE from the shared database through a running node",
                nargs="?",
                const="",
            ),
            option(
                "--node ID",
                "with --anchors: id of the node that wrote the log (default: the data directory's node)",
                default="",
            ),
            CONNECTION,
            exit_codes={"0": "all records are intact", "1": "problems were found and listed"},
        ),
        *audit_anchors.COMMANDS,
        Command(
            "show - Show audit records",
            "Print the newest records, oldest first. Does not verify them.",
            {
                "novacron audit show": "the last 20",
                "novacron audit show --cluster --search web": "records about web on all nodes",
                "novacron audit show --actor token:5f0c2b9d41e7a836": "what one token did",
                "novacron audit show --outcome denied --since 24h": "denied requests in the last day",
            },
            show_audit_log,
            option(
                "--last N", "audit records to show (default: %(default)s)", type=int, default=20
            ),
            _FILTERS,
            option("--search WORDS", "only records that contain all these words", default=""),
            flag(
                "--cluster",
                "show the records of all nodes through a running node, and report unreachable nodes",
            ),
            option("--node NODE", "with --cluster: only this node's records", dest="at_node"),
            CONNECTION,
        ),
        Command(
            "export - Export audit records",
            "Write records to standard output or to a new file with mode 0600, as JSON lines (the log's own\nformat), CSV, or CEF for log collectors. `verify --path` can check JSON lines and CSV.",
            {
                "novacron audit export --after 5120 | gzip > audit.jsonl.gz": "new records only",
                "novacron audit export --format csv --since 2026-01-01 --until 2026-02-01 --output january.csv": "a month, for a spreadsheet",
                "novacron audit export --format cef --since 1h | logger -t novacron": "into syslog",
            },
            export_audit_log,
            _AFTER,
            _FILTERS,
            option(
                "--format", "output format (default: %(default)s)", choices=FORMATS, default="jsonl"
            ),
            option("--output FILE", "new file to export the audit records to"),
            exit_codes={
                "0": "all records were exported",
                "1": "corrupt lines were skipped and counted",
            },
        ),
        reach=DATA_DIRECTORY,
        files={
            "DATA_DIR/audit/audit-*.jsonl": "the records, one JSON object per line",
            "DATA_DIR/secrets/audit.head": "number and hash of the last record",
        },
    )
]
