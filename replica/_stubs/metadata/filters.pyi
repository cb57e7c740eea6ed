from synod.metadata.query.filters import *
