"""Break a cluster under load. The exit status is 0 if all checkers are clean, and 1 if not."""

import argparse
import asyncio
import importlib
import pkgutil
import shlex
import signal
import sys
import tempfile
import time
from dataclasses import replace
from pathlib import Path

from server.local.commands import ROOT
from tests.chaos import forms
from tests.chaos.cluster import Feature, Layout
from tests.chaos.report.pages import summary, write_report
from tests.chaos.run import Plan, run
from tests.chaos.scenarios import DROPS, LIBRARY, Scenario


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        "python -m tests.chaos",
        description=__doc__,
        epilog="scenarios:\n" + "\n".join(f"{one.key:>9}  {one.title}" for one in LIBRARY + DROPS),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    names = [one.name for one in pkgutil.iter_modules(forms.__path__) if not one.ispkg]
    parser.add_argument("--form", choices=names, default="processes")
    parser.add_argument("--scenario", default="", help="such as 1,2+6; default: all of the form")
    parser.add_argument("--seed", type=int, default=1, help="chooses the order and the victims")
    parser.add_argument(
        "--minutes", type=float, default=0, help="play random scenarios for this many minutes"
    )
    parser.add_argument(
        "--sites",
        type=int,
        choices=(1, 2),
        default=1,
        help="number of sites; two replicate to each other",
    )
    parser.add_argument("--rate", type=float, default=30, help="messages a second; default: 30")
    parser.add_argument(
        "--folder", type=Path, default=ROOT / "build/chaos", help="folder for logs and reports"
    )
    return parser


def _chosen(options: argparse.Namespace, features: Feature) -> list[Scenario]:
    layout = Layout(sites=options.sites)
    offered = {
        one.key: replace(one, layout=layout) if one.layout == Layout() else one
        for one in LIBRARY + DROPS
        if one.needs in features
    }
    keys = options.scenario.lower().replace(",", " ").split()
    if unknown := [key for key in keys if key not in offered]:
        _parser().error(
            f"the form {options.form} has no scenario {unknown[0]}; it has {', '.join(offered)}"
        )
    if keys:
        return [offered[key] for key in keys]
    if options.minutes:
        return [one for one in offered.values() if one.is_basic and one.layout == layout]
    return [offered[one.key] for one in LIBRARY if one.key in offered]


def main() -> int:
    options = _parser().parse_args()
    if not (options.minutes >= 0 and options.rate > 0):
        _parser().error("--minutes must be 0 or more, and --rate more than 0")
    form = importlib.import_module(f"{forms.__name__}.{options.form}")
    scenarios = _chosen(options, form.FEATURES)
    form.prepare()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    options.folder.mkdir(parents=True, exist_ok=True)
    passed = True
    for layout, outage_s in dict.fromkeys((one.layout, one.outage_s) for one in scenarios):
        prefix = time.strftime(f"%Y%m%d-%H%M%S-{options.form}-")
        folder = Path(tempfile.mkdtemp(prefix=prefix, dir=options.folder)).resolve()
        print(f"logs and history: {folder}", flush=True)
        fitting = [one for one in scenarios if (one.layout, one.outage_s) == (layout, outage_s)]
        plan = Plan(fitting, layout, options.seed, options.minutes, options.rate)
        result = asyncio.run(run(form, plan, folder))
        report = write_report(result, f"python -m tests.chaos {shlex.join(sys.argv[1:])}", folder)
        print(f"{summary(result)}\nreport: {report}", flush=True)
        passed &= result.passed
    return 0 if passed else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)
