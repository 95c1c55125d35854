ImplLang = cpp
