"""Reports the application's transactions to the native library, which decides how long their locks last.

Nothing here knows a framework. Each module imports only those that follow it: `tracker`, `statements`,
`snapshot`, `doubt`, `transaction`, `link`, `abandoned` and `progress`.
"""
