"""Module paths of earlier releases that pickles refer to; see `replica.aliases`."""

MOVED = {"deploy.described": "deploy.directory", "deploy.running": "deploy.supervisor"}
