"""The sets of seeds that the tests run."""

import itertools
import subprocess

import kiel
from tests.simulation.command import ROOT
from tests.simulation.settings import choose
from tests.simulation.workloads import WORKLOADS

# Add each seed that fails in a soak run, once its cause is fixed.
ONCE_FAILED = """
    1047 1048 1483 1716 2117 2651 3230 3598 3867 5038 8717 20495 31062 31262 40235 41554 41587 41710 42512 42901
    43021 43261 43388 43493 45002 46123 47269 47326 48526 49212 49849 49863 52775
    42225 42779 43881 44755 44942 47966 48128 48239 51373 52448 87756 93646
    100174 101369 101826 102302 102516 103720 103828 103986 104191 104476 104996 105572 107872 109244
    201647 201969 202711 204949 300035 300419 300636 307410 308167 305406 301859 308109 304331
    1375 304733 400067 400229 400501 400901 401414 402273
    5501521926 5501523041 5501525873 5501526132 5501526798 5501528051 5501529708 5501529843
    3381132069 3381132638 3381135446 3381136968 3381137833 3381138185
    5921860662 5921860991 5921863298 5921868316 5921869876
    9130000547 9130000949 9430000537 9430001114 9500000943 9500001920 9600000401 9920000938 9940000872
    1778 3164 3767 9960000169 9960000215 9960000536 9960000835 9960000921
    1632 2132 2204 3258 3456 3718 4292 4433 9980000991
    388 801 988 1067 1207 2013 2131 2157 4275 5879 8325 9499 700733 9990000688 9991000358
    71724 97678 20177 400 2100533 2100648
"""
# The range of seeds alone has too few of group-pause for each kind of group and way to consume.
_PAUSES = [457, 520, 529, 1711, 1937, 2352]
# Cheap workloads get more seeds, and expensive ones fewer: {workload: the end of its range of seeds}.
_ENDS = {
    "table": 850,
    "transactions": 500,
    "share": 380,
    "process": 400,
    "manual": 850,
    "manual-transform": 850,
    "replay": 1200,
}
_DEFAULT_END = 421
SOAK_SEED_COUNT = 10000
# Two of these quick seeds reach each check and situation. Seeds shift with the code, and CI then has to run more of
# the others. To renew the list, run: python -m tests.simulation quick --cover -j 2
_COVERING = """
    4 7 11 12 13 19 20 30 34 37 38 42 48 58 64 67 72 80 82 88 93 99 103 105 110 111 114 142 143 145 151 154 156 161 165
    167 170 176 180 181 183 190 193 197 200 202 203 204 207 211 213 214 217 220 221 222 223 225 226 227 228 231 235 237
    238 243 249 252 253 254 255 257 260 265 266 267 274 275 278 279 282 286 290 292 293 300 301 302 305 308 312 326 327
    331 333 341 350 361 362 364 372 377 381 407 410 414 418 520 529 837 842 1047 1177 1184 1711 2352 3867 5038 8325
    20495 48239 48526 49212 71724 100174 101826 102516 103720 103986 307410 5501525873 5921860991 9500000943 9991000358
"""


def first_seeds():
    """Return the quick seeds that CI always runs."""
    return sorted({*sample_seeds(2), *map(int, _COVERING.split())})


def quick_seeds():
    """Return the quick seeds, starting with ``first_seeds()``."""
    ranges = [seed for seed in range(1, max(_ENDS.values())) if seed < _ENDS.get(choose(seed).workload, _DEFAULT_END)]
    return list(dict.fromkeys([*first_seeds(), *ranges, *_PAUSES, *map(int, ONCE_FAILED.split())]))


def sample_seeds(count):
    """Return the first `count` seeds of each workload."""
    missing = dict.fromkeys(WORKLOADS, count)
    seeds = []
    for seed in itertools.count(1):
        workload = choose(seed).workload
        if missing[workload]:
            missing[workload] -= 1
            seeds.append(seed)
        if not any(missing.values()):
            return seeds


def soak_seeds(commit):
    """Return a range that depends on a commit's hash, so that each commit tries new seeds."""
    first = (1 + int(commit[:5], 16)) * SOAK_SEED_COUNT
    return range(first, first + SOAK_SEED_COUNT)


def current_commit():
    """A source distribution has no commit, so its version stands in."""
    if not (ROOT / ".git").exists():
        return kiel.__version__.replace(".", "").encode().hex()[::-1]
    return subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=ROOT, text=True)
