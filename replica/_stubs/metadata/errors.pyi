from synod.metadata.errors import *
