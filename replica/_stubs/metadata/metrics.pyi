from synod.metadata.metrics import *
