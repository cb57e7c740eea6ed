from synod.metadata.properties import *
