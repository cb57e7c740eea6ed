"""Container images of Synod and etcd: building them, and preparing the hosts that run them."""
