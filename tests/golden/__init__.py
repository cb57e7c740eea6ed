"""Golden bytes: the recorded encoding of every wire message and durable record.

`golden.json` maps each name to hexadecimal encodings, oldest first. The last is what this release writes for an example
generated from the declared type (`tests.golden.examples`), and all must stay readable. When a type gains a field at its
end, its test fails until the new encoding is recorded:

    python -m tests.golden add

That only appends. It fails for any other change, because the old bytes would no longer decode.
"""
