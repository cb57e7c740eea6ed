from synod.metadata.model import *
