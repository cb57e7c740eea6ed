from synod.metadata.rendering.graphs import *
