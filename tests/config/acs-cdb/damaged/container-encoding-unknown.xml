<?xml version="1.0" encoding="EBCDIC-CP-DE"?>
<Container ImplLang="cpp"/>
