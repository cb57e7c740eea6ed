from synod.metadata.objects import *
