from synod.metadata.assets import *
