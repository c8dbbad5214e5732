"""The reports of the last boots, each with a CRC-32: ``boot/reports/<UTC time>-<boot id>.json``."""

from __future__ import annotations

import calendar
import time
import zlib
from pathlib import Path
from typing import Final

from novacron.boot.report import BootReport, ReportError
from novacron.data_directory import DataDirectory
from novacron.durable import make_directory, write_durably
from novacron.errors import NotFoundError
from novacron.system import rights

_CHECKSUM: Final = "checksum"
_STAMP_FORMAT: Final = "%Y%m%dT%H%M%S"


class ReportNotFoundError(ReportError, NotFoundError):
    """No stored boot report matches the selector."""

    code = "boot.report.not_found"
    missing = "boot_report"


class ReportStore:
    """The boot reports of one data directory. Methods block; use a worker thread."""

    def __init__(self, data_directory: DataDirectory, keep: int = 10) -> None:
        """Open the store, which retains the latest *keep* reports (``boot.keep_reports``)."""
        self._data_directory = data_directory
        self.directory: Final = data_directory.boot / "reports"
        self.keep: Final = keep

    def write(self, report: BootReport) -> Path:
        """Durably save a boot's report, then delete the oldest. On OSError nothing is deleted."""
        make_directory(self.directory)
        paths = self.paths()
        path = next(
            (path for path in paths if _boot_id_from_file_name(path) == report.boot_id), None
        )
        if path is None:
            path = self.directory / f"{self._stamp(report, paths)}-{report.boot_id}.json"
        write_durably(path, encode(report))
        for old in [other for other in paths if other != path][self.keep - 1 :]:
            old.unlink(missing_ok=True)
        return path

    def paths(self) -> list[Path]:
        """List the stored report files, newest first."""
        try:
            found = list(self.directory.glob("[0-9]*-*.json"))
        except OSError:
            return []
        return sorted(found, key=lambda path: path.name, reverse=True)

    def read(self, path: Path) -> BootReport:
        """Read one boot report. A corrupt file is quarantined; the ReportError says where to."""
        try:
            return read_report(path, checksum_needed=True)
        except ReportNotFoundError:
            raise
        except ReportError as exc:
            try:
                moved = self._data_directory.quarantine(path)
            except OSError as failure:
                exc.remedy = f"remove {path}; it could not be quarantined ({failure.strerror})"
            else:
                exc.remedy = f"no action is needed; the file was moved to {moved}"
            raise

    def newest(self, count: int | None = None) -> tuple[list[BootReport], list[ReportError]]:
        """Return the latest *count* readable reports, newest first, and any read errors."""
        reports: list[BootReport] = []
        problems: list[ReportError] = []
        for path in self.paths():
            if count is not None and len(reports) >= count:
                break
            try:
                reports.append(self.read(path))
            except ReportError as exc:
                problems.append(exc)
        return reports, problems

    def find(self, selector: str) -> BootReport:
        """Find a boot report by position (``-1`` is the latest), boot id prefix, or file path.

        Raises ReportNotFoundError unless exactly one matches, and ReportError if it is corrupt.
        """
        paths = self.paths()
        if selector.startswith("-") and selector[1:].isdecimal() and int(selector[1:]) > 0:
            position = int(selector[1:])
            if position > len(paths):
                raise ReportNotFoundError(
                    f"no boot report {selector}",
                    why=f"{_describe_report_count(len(paths))} stored in {self.directory}",
                    remedy="boot once, or choose another data directory with --data-dir"
                    if not paths
                    else f"choose one of -1 to -{len(paths)}",
                    key="boot.keep_reports",
                )
            return self.read(paths[position - 1])
        if "/" in selector or selector.endswith(".json"):
            with rights.as_reader(selector):
                return read_report(Path(selector))
        matches = [
            path
            for path in paths
            if selector and _boot_id_from_file_name(path).startswith(selector)
        ]
        if len(matches) != 1:
            known = ", ".join(_boot_id_from_file_name(path)[:8] for path in (matches or paths)[:10])
            raise ReportNotFoundError(
                f"no unique boot report matches {selector!r}",
                why=f"{len(matches)} boot ids have this prefix",
                remedy=f"choose one of {known}" if known else "boot the node first",
                key="boot.keep_reports",
            )
        return self.read(matches[0])

    def _stamp(self, report: BootReport, paths: list[Path]) -> str:
        """Return a file name timestamp that sorts last, even if the clock went back."""
        stamp = _format_file_timestamp(report.started)
        if paths and (newest := paths[0].name.rpartition("Z-")[0]) >= stamp[:-1]:
            stamp = _next_stamp(newest) or stamp
        return stamp


def encode(report: BootReport) -> bytes:
    """Serialize a boot report as one JSON object with a trailing checksum field."""
    body = report.dumps()
    crc = f"{zlib.crc32(body.encode()):08x}"
    return f'{body[:-1]}, "{_CHECKSUM}": "crc32:{crc}"}}\n'.encode()


def read_report(path: Path, *, checksum_needed: bool = False) -> BootReport:
    """Read a boot report from any path; one written by ``--report`` has no checksum.

    Raises ReportNotFoundError if missing or unreadable, and ReportError if corrupt or not a report.
    """
    try:
        content = path.read_bytes()
    except OSError as exc:
        raise ReportNotFoundError(
            f"cannot read the boot report {path}", why=exc.strerror or str(exc)
        ) from exc
    try:
        return _parse_checksummed_report(content, checksum_needed)
    except ReportError as exc:
        exc.what = f"cannot read the boot report {path}"
        raise


def _parse_checksummed_report(content: bytes, checksum_needed: bool) -> BootReport:
    """Parse the JSON report of a node's startup and verify its CRC-32 checksum."""
    try:
        text = content.decode()
    except UnicodeDecodeError as exc:
        raise ReportError("cannot read the boot report", why="invalid UTF-8") from exc
    report = BootReport.loads(text)
    stored = report.data.pop(_CHECKSUM, None)
    if stored is None and not checksum_needed:
        return report
    body, separator, _ = text.rpartition(f', "{_CHECKSUM}": ')
    if not separator or stored != f"crc32:{zlib.crc32((body + '}').encode()):08x}":
        raise ReportError("cannot read the boot report", why="checksum mismatch")
    return report


def _format_file_timestamp(epoch: float) -> str:
    whole, milliseconds = divmod(round(epoch * 1000), 1000)
    return time.strftime(_STAMP_FORMAT, time.gmtime(whole)) + f".{milliseconds:03d}Z"


def _next_stamp(stamp: str) -> str | None:
    """Return the timestamp 1 ms after *stamp* (given without its Z), or None if invalid."""
    try:
        seconds, _, milliseconds = stamp.partition(".")
        epoch = calendar.timegm(time.strptime(seconds, _STAMP_FORMAT))
        return _format_file_timestamp(epoch + (int(milliseconds) + 1) / 1000)
    except ValueError:
        return None


def _boot_id_from_file_name(path: Path) -> str:
    return path.name.partition("Z-")[2].removesuffix(".json")


def _describe_report_count(number: int) -> str:
    """Return "one report is" or "N reports are", for an error message."""
    return "one report is" if number == 1 else f"{number} reports are"
