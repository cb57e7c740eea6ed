from synod.metadata.transfer import *
