"""The arguments of ``python -m novacron.boot``."""

from __future__ import annotations

import argparse

from novacron.config.options import add_configuration_options

EPILOG = """\
exit status:
  0   stopped cleanly (or: --exit-when-ready, and everything is healthy)
  1   the boot failed and was rolled back, or a critical component was lost at run time
  2   usage error
  3   degraded; only with --exit-when-ready
  78  the configuration is invalid

signals:
  SIGTERM, SIGINT   stop gracefully, or roll back a boot; a second signal forces the stop
  SIGHUP            reload the configuration keys that can be reloaded

examples:
  python -m novacron.boot
  python -m novacron.boot --config /etc/novacron/node.yaml --set api.port=0
  python -m novacron.boot --check --config node.yaml
  python -m novacron.boot --plan --json
  python -m novacron.boot --analyze blame
  python -m novacron.boot --analyze plot --output boot.svg
  python -m novacron.boot --analyze diff --boot -2 --boot -1

files:
  DATA_DIR/boot/reports/   reports of the last boots (boot.keep_reports)
  DATA_DIR/log/            logs
"""


def parser() -> argparse.ArgumentParser:
    """Build the argument parser of ``python -m novacron.boot``."""
    result = argparse.ArgumentParser(
        prog="python -m novacron.boot",
        usage="%(prog)s [OPTION ...]",
        description="Boot a NovaCron node and serve until stopped.",
        epilog=EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    add_configuration_options(result)
    boot = result.add_argument_group("boot")
    boot.add_argument(
        "--ready-file",
        metavar="PATH",
        help="write pid, boot_id, seconds, state, degraded and addresses as JSON to PATH atomically when the node is READY; removed when it stops",
    )
    boot.add_argument(
        "--report",
        metavar="FILE",
        help="write the full boot report to FILE, even if the boot fails",
    )
    boot.add_argument(
        "--exit-when-ready",
        action="store_true",
        help="stop gracefully once READY: exit 0, or 3 if degraded",
    )
    boot.add_argument(
        "--last-known-good",
        action="store_true",
        help="use the configuration of the last boot that became READY instead of the current one",
    )
    boot.add_argument("--modules", metavar="FILE", help=argparse.SUPPRESS)
    modes = result.add_argument_group("instead of booting").add_mutually_exclusive_group()
    modes.add_argument(
        "--check",
        action="store_true",
        help="check whether the node could boot, without changing anything; exit 78 if the configuration is invalid, 1 if a resource that it names is unusable",
    )
    modes.add_argument(
        "--plan",
        action="store_true",
        help="show the start order of the components, with retries and worst-case times",
    )
    modes.add_argument(
        "--analyze",
        choices=("blame", "critical-path", "plot", "json", "diff"),
        help="show where an earlier boot spent its time",
    )
    details = result.add_argument_group("options for --plan and --analyze")
    details.add_argument(
        "--boot",
        action="append",
        metavar="BOOT",
        help="boot to analyze: -1 for the latest (default), -2 for the one before, a boot id, or a report file; --analyze diff takes two",
    )
    details.add_argument("--json", action="store_true", help="print JSON")
    details.add_argument(
        "-o", "--output", metavar="FILE", help="write analysis to FILE, not stdout"
    )
    return result


def parse(arguments: list[str] | None) -> argparse.Namespace:
    """Parse the node's command line. Raises SystemExit(2) on a usage error."""
    result = parser()
    args = result.parse_args(arguments)
    if args.last_known_good and (args.check or args.plan or args.analyze):
        result.error("--last-known-good cannot be combined with --check, --plan or --analyze")
    if args.boot and not args.analyze:
        result.error("--boot requires --analyze")
    if args.output and not args.analyze:
        result.error("-o/--output requires --analyze")
    if args.json and not (args.analyze or args.plan or args.check):
        result.error("--json requires --analyze, --plan or --check")
    return args
