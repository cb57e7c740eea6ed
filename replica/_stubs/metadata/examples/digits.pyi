from synod.metadata.examples.digits import *
