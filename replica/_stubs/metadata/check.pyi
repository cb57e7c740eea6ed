from synod.metadata.check import *
