from synod.metadata.objects.history import *
