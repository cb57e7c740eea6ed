"""Building blocks of protocols that embed other protocols, usually several MultiPaxos logs."""
