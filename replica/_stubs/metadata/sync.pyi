from synod.metadata.sync import *
