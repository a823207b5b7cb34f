"""Private files on Windows, by the rule that OpenSSH applies to its keys there.

A *SID* identifies a user or group. A file's *ACL* (or DACL) lists the SIDs that have access, one
per *entry* (ACE). *SDDL* is the text form of such a list. The functions call the Win32 API through
`ctypes`, and exist only on Windows.

Only the user, SYSTEM and the Administrators group may own a private file or have access to it.
"""

import ctypes
import functools
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from ctypes import byref, c_void_p, c_wchar_p, wintypes
from typing import Any

# Sources: winnt.h, accctrl.h, fileapi.h, and "Well-known SIDs" in Microsoft's documentation.
_SYSTEM = "S-1-5-18"
_ADMINISTRATORS = "S-1-5-32-544"
_EVERYONE = "S-1-1-0"
_OWNER_RIGHTS = "S-1-3-4"

_OWNER = 0x1
_DACL = 0x4
_PROTECTED_DACL = 0x80000000
_FILE_OBJECT = 1
_TOKEN_USER = 1
_SDDL_REVISION = 1
_TOKEN_QUERY = 0x8
_GENERIC_WRITE = 0x40000000
_CREATE_NEW = 1
_NORMAL_FILE = 0x80
_ALLOWING_TYPES = (0x0, 0x9)
"""ACCESS_ALLOWED_ACE_TYPE and ACCESS_ALLOWED_CALLBACK_ACE_TYPE."""
_INHERIT_ONLY = 0x8
_SID_OFFSET = 8
"""In an access control entry, the SID follows the header and the access mask."""
_CURRENT_PROCESS = c_void_p(-1)
_INVALID_HANDLE = c_void_p(-1)


class _SecurityAttributes(ctypes.Structure):
    _fields_ = (("length", wintypes.DWORD), ("descriptor", c_void_p), ("inherit", wintypes.BOOL))


if sys.platform == "win32":
    import msvcrt

    _advapi = ctypes.WinDLL("advapi32", use_last_error=True)
    _kernel = ctypes.WinDLL("kernel32", use_last_error=True)
    _kernel.CreateFileW.restype = c_void_p

    def create_private_file(path: str) -> int:
        """Create a file that is private from the start, and return its descriptor."""
        with _private_descriptor(inheritance="") as descriptor:
            attributes = _SecurityAttributes(ctypes.sizeof(_SecurityAttributes), descriptor, False)
            handle = _kernel.CreateFileW(
                path, _GENERIC_WRITE, 0, byref(attributes), _CREATE_NEW, _NORMAL_FILE, None
            )
            _check(handle != _INVALID_HANDLE.value)
        return msvcrt.open_osfhandle(handle, os.O_WRONLY | os.O_NOINHERIT)

    def restrict_folder(path: str) -> None:
        """Replace a directory's inherited ACL with a private one."""
        with _private_descriptor(inheritance="OICI") as descriptor:
            _check(_advapi.SetFileSecurityW(path, _DACL | _PROTECTED_DACL, descriptor))

    def privacy_problem(path: str) -> str:
        """Return who else can reach a file, with the remedy; empty if it is private."""
        owner = c_void_p()
        acl = c_void_p()
        descriptor = c_void_p()
        error_code = _advapi.GetNamedSecurityInfoW(
            path,
            _FILE_OBJECT,
            _OWNER | _DACL,
            byref(owner),
            None,
            byref(acl),
            None,
            byref(descriptor),
        )
        if error_code:
            raise ctypes.WinError(error_code)
        with _freed(descriptor):
            owner_sid = _sid_text(owner) if owner.value else _EVERYONE
            allowed = set(_allowed_sids(acl)) if acl.value else {_EVERYONE}  # FAT has no ACLs
        user = _user_sid()
        trusted = {user, _SYSTEM, _ADMINISTRATORS, _OWNER_RIGHTS}
        if owner_sid not in trusted:
            return f'belongs to {owner_sid}, not to this user; run `takeown /f "{path}"`'
        if others := sorted(allowed - trusted):
            removed = " ".join(f"*{sid}" for sid in others)
            return (
                f"is open to other users ({', '.join(others)}); run "
                f'`icacls "{path}" /inheritance:r /grant:r *{user}:F /remove:g {removed}`'
            )
        return ""

    def _allowed_sids(acl: c_void_p) -> Iterator[str]:
        entry = c_void_p()
        index = 0
        while _advapi.GetAce(acl, index, byref(entry)) and entry.value:
            kind, flags = ctypes.string_at(entry, 2)
            if kind in _ALLOWING_TYPES and not flags & _INHERIT_ONLY:
                yield _sid_text(c_void_p(entry.value + _SID_OFFSET))
            index += 1

    @functools.cache
    def _user_sid() -> str:
        token = c_void_p()
        size = wintypes.DWORD()
        user = (c_void_p * 32)()  # a TOKEN_USER, followed by the SID that it points to
        _check(_advapi.OpenProcessToken(_CURRENT_PROCESS, _TOKEN_QUERY, byref(token)))
        try:
            _check(
                _advapi.GetTokenInformation(
                    token, _TOKEN_USER, user, ctypes.sizeof(user), byref(size)
                )
            )
        finally:
            _kernel.CloseHandle(token)
        return _sid_text(c_void_p(user[0]))

    def _sid_text(sid: c_void_p) -> str:
        text = c_wchar_p()
        _check(_advapi.ConvertSidToStringSidW(sid, byref(text)))
        with _freed(text):
            return text.value or ""

    @contextmanager
    def _private_descriptor(*, inheritance: str) -> Iterator[c_void_p]:
        sids = (_user_sid(), _SYSTEM, _ADMINISTRATORS)
        # A protected DACL, which inherits nothing, with full access for each of these SIDs.
        sddl = "D:P" + "".join(f"(A;{inheritance};FA;;;{sid})" for sid in sids)
        descriptor = c_void_p()
        _check(
            _advapi.ConvertStringSecurityDescriptorToSecurityDescriptorW(
                sddl, _SDDL_REVISION, byref(descriptor), None
            )
        )
        with _freed(descriptor):
            yield descriptor

    @contextmanager
    def _freed(pointer: Any) -> Iterator[None]:
        try:
            yield
        finally:
            _kernel.LocalFree(pointer)

    def _check(is_successful: object) -> None:
        if not is_successful:
            raise ctypes.WinError(ctypes.get_last_error())
