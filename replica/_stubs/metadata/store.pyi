from synod.metadata.store import *
