"""The boot engine: starts, supervises and stops components. It knows no concrete component.

Start reading at ``engine``. ``registry`` and ``graph`` order the components; ``phase``, ``runtime`` and
``unit`` start them; ``supervisor`` and ``health`` watch them; ``stop`` ends them. ``checkpoint``,
``journal`` and ``undo`` recover from a crash. ``view``, ``notify`` and ``report`` show the ``events``.
"""
