from synod.metadata.bulk_load import *
