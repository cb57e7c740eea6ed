from synod.metadata.examples import *
