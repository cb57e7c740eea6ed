"""Administration of any running cluster or store, however it was started: Synod's admin service, and etcd's."""
