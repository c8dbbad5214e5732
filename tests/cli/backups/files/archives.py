"""Tar archives as a hostile guest would like them to be."""

import io
import tarfile


def member(name, kind=tarfile.REGTYPE, data=b"", **fields):
    header = tarfile.TarInfo(name)
    header.type, header.size = kind, len(data) if kind == tarfile.REGTYPE else 0
    header.mode, header.mtime = 0o755, 1_600_000_000
    for field, value in fields.items():
        setattr(header, field, value)
    return header, data


def folder(name, **fields):
    return member(name, tarfile.DIRTYPE, **fields)


def file(name, data=b"guest", **fields):
    return member(name, data=data, **fields)


def link(name, target):
    return member(name, tarfile.SYMTYPE, linkname=str(target))


def hard_link(name, target):
    return member(name, tarfile.LNKTYPE, linkname=str(target))


def archive(*members):
    written = io.BytesIO()
    with tarfile.open(fileobj=written, mode="w", encoding="utf-8") as tar:
        for header, data in members:
            tar.addfile(header, io.BytesIO(data))
    return written.getvalue()
