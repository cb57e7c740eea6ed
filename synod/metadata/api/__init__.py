"""The top-level functions of `synod`, and the objects that they return."""
