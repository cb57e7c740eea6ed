"""Module paths of earlier releases (see `replica.aliases`)."""

MOVED = {
    "replica.verification.picture": "replica.verification.diagram",
    "replica.verification.vocabulary": "replica.verification.operations",
    "replica.verification.witness": "replica.verification.revision_order",
    "replica.verification.facts": "replica.verification.key_facts",
}
