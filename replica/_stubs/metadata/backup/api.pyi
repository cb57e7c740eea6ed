from synod.metadata.backup.api import *
