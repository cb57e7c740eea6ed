from synod.metadata.backup import *
