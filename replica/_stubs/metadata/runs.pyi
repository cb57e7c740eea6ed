from synod.metadata.lifecycle.outputs import Output as Output
from synod.metadata.tracking.manager import *
