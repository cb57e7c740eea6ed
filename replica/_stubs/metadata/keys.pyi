from synod.metadata.storage.keys import *
