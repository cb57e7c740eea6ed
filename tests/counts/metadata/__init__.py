"""What metadata calls cost, and that they are correct although they prepare from stale data."""
