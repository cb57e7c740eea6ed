"""What `synod --help` says about each built-in command, so that it has to import none of them.

Each summary is the first sentence of the command's own help. A test compares them.
"""

from typing import Final

SECTIONS: Final = {
    "Keys": {
        "put": "Set KEY to VALUE.",
        "get": "Print the value of KEY.",
        "range": "Print the keys that begin with PREFIX (all keys without one), in order.",
        "delete": "Remove KEY.",
        "add": "Add DELTA (1 if not given) to the decimal integer at KEY and print the sum.",
        "txn": "Run the transaction in a JSON DOCUMENT (a file, or standard input).",
        "watch": "Print every change of the keys that begin with PREFIX (all keys without one), as it happens.",
        "lease": "Manage leases.",
        "lock": "Hold the lock NAME while COMMAND runs, or without one until interrupted.",
    },
    "Cluster": {
        "cluster": "Start, inspect and inject faults into a cluster on this machine or on several.",
        "use": "Choose the cluster for programs and commands that name no store, or show the choice.",
        "status": "Show every replica of the cluster.",
        "top": "Show live replica status: role, ballot, lag, throughput and queues.",
        "serve": "Run one replica until it receives SIGTERM or SIGINT.",
        "format": "Initialize an empty directory as a replica's data directory.",
        "member": "List and change the members of a cluster.",
        "leader": "Transfer the leadership, or choose its region.",
        "drain": "Take REPLICA (an id, or 'leader') out of service before stopping or moving it.",
        "protocol": "List the installed protocols, or show one's options and the tags of its messages and records.",
        "upgrade": "Keep a rolling upgrade reversible, or finalize it.",
    },
    "Cluster data": {
        "backup": (
            "Write all keys, leases, users and roles to FILE, or with - to standard output, "
            "while the store keeps serving."
        ),
        "restore": "Create a store from the backup FILE, or with - from standard input.",
        "restore-prefix": "Bring the keys that began with PREFIX back into the running store.",
        "recover": "Recover a stopped replica's data DIRECTORY after the permanent loss of a majority.",
        "migrate": "Copy keys and leases from another store, or back to it.",
        "verify": "Compare the state of all running replicas at one log position.",
        "inspect": "Summarize the data DIRECTORY of a stopped replica, and report corruption.",
        "usage": "Show the keys, live bytes, history and quota of each prefix.",
        "quota": "Limit the data of a team, a key prefix or the whole store.",
        "compact": "Discard the versions that were superseded at or before REVISION.",
        "retention": "Turn automatic compaction on or off.",
        "defrag": "Return unused disk space of REPLICAS (default: all) to the file system, one replica at a time.",
    },
    "Cluster security": {
        "certs": "Issue certificates in DIRECTORY, creating a certificate authority (CA) there if necessary.",
        "auth": "Enable or disable authentication; log in, and manage your own password and tokens.",
        "team": "Give each team a metadata store of its own, and manage its members.",
        "user": "Manage the cluster's users.",
        "role": "Manage the cluster's roles.",
        "token": "Create a token and print it once; or update, rotate, revoke, list or import tokens.",
    },
    "Machine learning": {
        "console": "Serve the web console and MLflow's REST API for the metadata store.",
        "md": "Machine-learning metadata: types, artifacts, runs, versions, lineage.",
        "data": "Publish, read, profile and compare data set versions, and find and repair errors.",
        "demo": "Run a self-contained demonstration.",
    },
    "Lab": {
        "advise": "Recommend a protocol for a workload on a network.",
        "bench": "Benchmark protocols and systems, and check every run for linearizability.",
        "model": "Predict performance with the analytic models of Synod and of the SIGMOD 2019 study.",
        "simulate": "Run a protocol in the deterministic simulator.",
        "check": "Check whether a recorded HISTORY of client operations is linearizable.",
    },
}

SUMMARIES: Final = {
    **{name: summary for section in SECTIONS.values() for name, summary in section.items()},
    "version": "Show the versions of Synod, Python and the main dependencies.",
}
