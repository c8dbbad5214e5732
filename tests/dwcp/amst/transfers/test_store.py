from __future__ import annotations

import json
import os
import time
from pathlib import Path
from typing import Any

import pytest

from novacron.dwcp.amst.transfers.counters import Totals
from novacron.dwcp.amst.transfers.options import TransferOptions
from novacron.dwcp.amst.transfers.store import (
    MAX_ENDED,
    IncomingStore,
    OutgoingStore,
    TransferLedger,
    TransferRecord,
)
from novacron.dwcp.hde.report import CodecTotals, CompressionReport, StageSeconds

ID = "0123456789abcdef" * 2


# As the last release wrote them.
OUTGOING = json.loads("""{"format": 1, "id": "0123456789abcdef0123456789abcdef", "peer": "node",
"paths": ["/a"], "path": "b", "priority": "urgent", "limit_bps": 9, "overwrite": true,
"on_change": "restart", "recursive": false, "chunk_bytes": 65536, "created_at": 1.5, "pulled": true,
"confined": true, "deadline_at": 9.5, "paused": true, "state": "paused", "why": "w", "remedy": "r",
"started_at": 2.5, "finished_at": null, "destination": "/b", "files_total": 3, "files_done": 2,
"bytes_total": 90, "bytes_done": 80, "bytes_moved": 70, "bytes_zero": 6, "bytes_resent": 5,
"wire_bytes": 77, "files_skipped": 1, "codec": "lz4", "coding": {}, "tenant": "acme",
"dedup": "always", "bytes_deduplicated": 4, "floor_bps": 8}""")
INCOMING = json.loads("""{"format": 1, "id": "0123456789abcdef0123456789abcdef", "peer": "node",
"path": "x", "into": true, "overwrite": true, "on_change": "restart", "priority": "urgent",
"created_at": 1.5, "prefix": "", "root": "/srv", "paths": ["a"], "recursive": false, "limit_bps": 9,
"deadline_at": 9.5, "state": "failed", "why": "w", "remedy": "r", "started_at": 2.5, "finished_at": 3.5,
"files_total": 3, "bytes_total": 90, "files_done": 2, "bytes_done": 80, "tenant": "acme",
"dedup": "never", "again": true}""")


def outgoing(number: int = 0, *, ended: bool = False) -> TransferRecord:
    return TransferRecord(
        f"{number:032x}",
        "node",
        1000.5 + number,
        TransferOptions(["/a", "/ü"], "b"),
        chunk_bytes=65536,
        state="done" if ended else "moving",
        finished_at=2000.0 if ended else None,
    )


def incoming() -> TransferRecord:
    return TransferRecord(ID, "node", 5.0, TransferOptions([], "x", overwrite=True), prefix="x")


def test_what_is_saved_is_loaded_the_oldest_first(tmp_path: Path) -> None:
    store = OutgoingStore(tmp_path / "outgoing")
    assert store.load() == []
    for number in (3, 1, 2):
        store.save(outgoing(number))
    store.save(outgoing(2)._replace(state="paused", paused=True))
    loaded = store.load()
    assert [record.id for record in loaded] == [outgoing(number).id for number in (1, 2, 3)]
    assert loaded[1].paused
    assert loaded[0] == outgoing(1)
    assert os.stat(tmp_path / "outgoing").st_mode & 0o777 == 0o700


def test_of_what_is_over_only_the_last_are_kept(tmp_path: Path) -> None:
    store = OutgoingStore(tmp_path)
    store.load()
    for number in range(MAX_ENDED + 5):
        store.save(outgoing(number, ended=True))
    store.save(outgoing(0)._replace(id="f" * 32))  # older than all, and under way
    assert len(store.load()) == MAX_ENDED + 1
    assert len(os.listdir(tmp_path)) == MAX_ENDED + 1
    assert store.load()[-1].id == outgoing(MAX_ENDED + 4).id


@pytest.mark.parametrize(
    "damage",
    [
        b"",
        b"\0" * 500,
        b"[]",
        b"{}",
        b'{"format": 1}',
        b"[" * 5000,
        json.dumps({**OUTGOING, "format": 2}).encode(),
        json.dumps({**OUTGOING, "paths": "abc"}).encode(),
        json.dumps({**OUTGOING, "paths": [1]}).encode(),
        json.dumps({**OUTGOING, "created_at": None}).encode(),
        json.dumps({**OUTGOING, "id": "no id"}).encode(),
        json.dumps({**OUTGOING, "state": "flying"}).encode(),
        json.dumps({**OUTGOING, "priority": "high"}).encode(),
        json.dumps({**OUTGOING, "created_at": float("nan")}).encode(),
        json.dumps({**OUTGOING, "limit_bps": -1}).encode(),
    ],
)
def test_a_damaged_record_is_set_aside_and_the_others_are_read(
    tmp_path: Path, damage: bytes
) -> None:
    store = OutgoingStore(tmp_path)
    store.save(outgoing(1))
    (tmp_path / f"{ID}.json").write_bytes(damage)
    assert store.load() == [outgoing(1)]
    assert (tmp_path / f"{ID}.json.unreadable").read_bytes() == damage
    assert store.load() == [outgoing(1)]


@pytest.mark.parametrize(
    ("kind", "name", "fields"),
    [(OutgoingStore, f"{ID}.json", OUTGOING), (IncomingStore, f"{ID}/transfer.json", INCOMING)],
)
def test_records_of_other_releases_are_read_and_written_with_the_same_keys(
    tmp_path: Path, kind: Any, name: str, fields: dict[str, Any]
) -> None:
    (tmp_path / ID).mkdir()
    (tmp_path / name).write_text(json.dumps({**fields, "newer": 1}))
    [record] = kind(tmp_path).load()
    kind(tmp_path).save(record)
    assert json.loads((tmp_path / name).read_text()) == fields


def test_an_incoming_record_lies_in_its_own_directory(tmp_path: Path) -> None:
    store = IncomingStore(tmp_path)
    assert store.load() == []
    store.save(incoming())
    (tmp_path / "something else").mkdir()
    (tmp_path / ("a" * 32)).mkdir()  # a crash before its record was written
    assert store.load() == [incoming()]
    (store.state_directory(ID) / "x.journal").write_bytes(b"x")
    store.remove(ID)
    assert store.load() == []
    store.remove(ID)


def test_a_record_that_was_copied_elsewhere_is_not_believed(tmp_path: Path) -> None:
    store = IncomingStore(tmp_path)
    store.save(incoming())
    os.rename(tmp_path / ID, tmp_path / ("b" * 32))
    assert store.load() == []


def test_the_age_is_that_of_the_last_change(tmp_path: Path) -> None:
    store = IncomingStore(tmp_path)
    assert store.age_seconds(ID) == 0.0
    store.save(incoming())
    old = time.time() - 5000
    for path in (tmp_path / ID, tmp_path / ID / "transfer.json"):
        os.utime(path, (old, old))
    assert store.age_seconds(ID) > 4000
    (tmp_path / ID / "entries").touch()
    assert store.age_seconds(ID) < 4000


# --- The ledger -------------------------------------------------------------------------------


def identity(number: int) -> bytes:
    return bytes([number]) * 32


def test_a_ledger_remembers_what_was_opened_and_finished(tmp_path: Path) -> None:
    ledger = TransferLedger(tmp_path)
    ledger.record_opened([("a", identity(1)), ("dir/ü", identity(2))])
    ledger.record_finished([("a", identity(1))])
    ledger.close()
    again = TransferLedger(tmp_path)
    # Until its part file is known to be gone, a finished file may have one.
    assert again.opened == {"a": identity(1).hex(), "dir/ü": identity(2).hex()}
    assert again.has_finished_file("a", identity(1))
    assert not again.has_finished_file("dir/ü", identity(2))
    again.record_removed(["a"])
    again.close()
    last = TransferLedger(tmp_path)
    assert last.opened == {"dir/ü": identity(2).hex()}
    assert last.has_finished_file("a", identity(1))
    assert not last.has_finished_file("a", identity(2))


def test_a_torn_line_is_as_if_it_had_not_been_written_and_later_ones_are_read(
    tmp_path: Path,
) -> None:
    ledger = TransferLedger(tmp_path)
    ledger.record_opened([("a", identity(1)), ("b", identity(2))])
    ledger.close()
    path = tmp_path / "entries"
    whole = path.read_bytes()
    first = whole.index(b"\n") + 1
    for cut in range(len(whole)):
        path.write_bytes(whole[:cut])
        again = TransferLedger(tmp_path)
        again.record_opened([("c", identity(3))])
        again.close()
        found = TransferLedger(tmp_path).opened
        assert found["c"] == identity(3).hex()
        assert set(found) == ({"a", "c"} if cut >= first else {"c"})


def test_a_line_that_is_nonsense_is_skipped(tmp_path: Path) -> None:
    (tmp_path / "entries").write_bytes(
        b'["done", "x", "not hex"]\n[]\n{}\n\xff\xfe\n["open", "a", "00"]\n["other", 1, 2]\n'
    )
    ledger = TransferLedger(tmp_path)
    assert ledger.opened == {"a": "00"}
    assert ledger._finished == set()


REPORT = CompressionReport(zstd=CodecTotals(2, 200, 50), cpu_seconds=StageSeconds(encode=0.5))


def test_how_a_transfer_was_encoded_is_kept(tmp_path: Path) -> None:
    store = OutgoingStore(tmp_path)
    options = TransferOptions(["/a"], "b", codec="zstd:-3")
    store.save(outgoing(1)._replace(options=options, totals=Totals(coding=REPORT.as_json())))
    (loaded,) = store.load()
    assert loaded.options.codec == "zstd:-3"
    assert CompressionReport.from_json(loaded.totals.coding) == REPORT


@pytest.mark.parametrize(
    ("name", "value"), [("codec", "gzip"), ("coding", {"zstd": 1}), ("coding", 3)]
)
def test_a_record_with_an_account_that_is_none_is_set_aside(
    name: str, value: object, tmp_path: Path
) -> None:
    store = OutgoingStore(tmp_path)
    (tmp_path / f"{ID}.json").write_text(json.dumps({**OUTGOING, name: value}))
    assert store.load() == []
    assert [path.suffix for path in tmp_path.iterdir()] == [".unreadable"]


def test_a_record_of_a_version_without_codecs_is_taken(tmp_path: Path) -> None:
    store = OutgoingStore(tmp_path)
    store.save(outgoing(1))
    (path,) = tmp_path.iterdir()
    document = json.loads(path.read_text())
    del document["codec"], document["coding"]
    path.write_text(json.dumps(document))
    (loaded,) = store.load()
    assert (loaded.options.codec, loaded.totals.coding) == ("", {})
