from synod.metadata.storage.database import *
