"""The files that clients replace in place through the artifact proxy: their URIs, records, locks and manifests."""
