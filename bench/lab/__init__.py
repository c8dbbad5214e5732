"""A network lab for benchmarks and tests: namespaces, rate-limited links and emulated WAN paths.

It is part of `bench` because tests may import benchmarks, but not the reverse. It needs root on
Linux; `netns.unavailable_reason` reports what is missing.
"""
